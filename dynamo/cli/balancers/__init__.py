"""The load balancer configurations that `dynamo connect` prints.

`discovery` finds a cluster's `upstreams`, from which `nginx` and `haproxy` render a file. Both
classify requests by the patterns in `routes`, and share their `durations`. The files in
`conf/nginx` and `conf/haproxy` are the output for the three nodes of the README.
"""
