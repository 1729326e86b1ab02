"""Runs the same requests, commands and settings with the last release and the working tree.

Whatever succeeded before must succeed with the same effect. Access decisions, file commands and
required packages must not differ at all. docs/internals/testing.md says how to choose builds.

    outcomes          records what a case did, and compares two records
    exceptions.toml   the permitted differences, each with the wrong result that it corrects
    corrections       the same for seeded jobs and restores, as predicates
    node              a node of one build, and a client that sends requests in its spelling
    operations        the requests of real clients
    extras            parameters, headers, elements and fields to add to them
    callers           the kinds of access keys
    claim_rules       policy statements for each use of a claim
    requests, commands, settings, policies, logins, file_commands, packages   run the cases
    jobs              seeded trees and jobs for cp, mv and rm
    restores          seeded histories of files, restored into versioned buckets in use
    metrics           the names, types and labels at /metrics
    response_fields   the JSON fields that each route declares
    table_headings    the columns of each table that the command prints
    client_programs   programs for the Python client of each build
    command_loop      runs many commands of a build in one interpreter
"""
