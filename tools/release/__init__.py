"""`make release`. The workflow .github/workflows/release.yml publishes its result.

project.py     reads the project's files and runs commands
checklist.py   finds the steps of docs/internals/releasing.md that are not done
benchmarks.py  checks that the published figures are those of this release
addresses.py   writes the addresses of the repository and the image into the packages
build.py       builds and checks the sdist, the wheel and the chart
smoke.py       stores a file through a wheel or an image
"""
