"""The syntax of the `pip` setting of programs and map-reduce apps."""

_NAME = r"[A-Za-z0-9]([\w.-]*[A-Za-z0-9])?"
_VERSION = r" *([=!~<>]=|[<>]) *\d[\w.!+*]* *"
#: Allow only a name, extras and versions, so that pip never sees an option, file or URL.
REQUIREMENT = (
    rf"(?a:(?!.*\.(whl|zip|tar|gz|tgz|bz2|xz)\b){_NAME}(\[{_NAME}(, ?{_NAME})*\])?"
    rf"({_VERSION}(,{_VERSION})*)?)"
)
