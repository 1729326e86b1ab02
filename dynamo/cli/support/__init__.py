"""What the commands share, above the Python client.

session, roster                                  global options, prompts and names of nodes
option_types, path_arguments                     the types of options and arguments
command_aliases, completion                      aliases and shell completion
terminal, change_warnings, public_names          output
originals                                        the JSON of a reply, for --json
partial_lists                                    lists that the client may see only in part
balancer_address, local_target, threads          S3 addresses, local files and parallel work
"""
