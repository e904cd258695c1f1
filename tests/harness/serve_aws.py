"""Runs moto. Signature and permission errors get AWS's format: `Error` directly in `ErrorResponse`, without moto's `Errors`."""

from moto.core import exceptions
from moto.server import main

begin = exceptions._RESTError.__init__


def begin_as_aws(error, *args, **named):
    begin(error, *args, **named)
    error.description = error.description.replace("<Errors>", "").replace("</Errors>", "")


exceptions._RESTError.__init__ = begin_as_aws
main()
