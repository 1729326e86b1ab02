"""The subcommand `dynamo completion`."""

import click
lazy from click.shell_completion import get_completion_class

lazy from dynamo.cli.root import root

_END_OF_BASH = """\
    done

    return 0
"""
_NO_SPACE = """\
    done

    # More follows after the slash of a bucket or a folder.
    [[ "${COMPREPLY[0]}" == */ ]] && compopt -o nospace
    return 0
"""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def command(shell: str) -> None:
    """Print a shell completion script.

    \b
        eval "$(dynamo completion bash)"       in ~/.bashrc
        eval "$(dynamo completion zsh)"        in ~/.zshrc
        dynamo completion fish | source        in ~/.config/fish/config.fish
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None, "click knows these shells"
    script = completion_class(root, {}, "dynamo", "_DYNAMO_COMPLETE").source()
    click.echo(script.replace(_END_OF_BASH, _NO_SPACE))
