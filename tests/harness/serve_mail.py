"""A mail server that writes each message as a line of JSON: serve_mail.py PORT [SECRET [CERTIFICATE]].

It rejects the mailbox `gone`. SECRET, if given, is the required password or token. With CERTIFICATE, STARTTLS is required.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

PORT, SECRET, CERTIFICATE = [*sys.argv[1:], "", ""][:3]


class Server(SMTP):
    # The limit for authentication lines (RFC 4954 section 4). Commands keep their shorter limit.
    line_length_limit = 12288


class Keep:
    async def auth_XOAUTH2(self, server: SMTP, _arguments: list[str]) -> AuthResult:
        proof = await server.challenge_auth("")
        user, _, rest = (proof if isinstance(proof, bytes) else b"").decode().partition("\x01")
        if user.startswith("user=") and rest == f"auth=Bearer {SECRET}\x01\x01":
            return AuthResult(success=True, auth_data=f"XOAUTH2 {user.removeprefix('user=')}")
        await server.challenge_auth('{"status":"401"}')
        return AuthResult(success=False, handled=False)

    async def handle_RCPT(self, _server: SMTP, _session: Session, envelope: Envelope, to: str, _options: list[str]) -> str:
        if to.startswith("gone@"):
            return "550 no such mailbox"
        envelope.rcpt_tos.append(to)
        return "250 OK"

    async def handle_DATA(self, _server: SMTP, session: Session, envelope: Envelope) -> str:
        message = email.message_from_bytes(envelope.original_content or b"", policy=email.policy.default)
        kept = {
            "from": envelope.mail_from,
            "to": envelope.rcpt_tos,
            "login": session.auth_data,
            "headers": {name.lower(): str(value) for name, value in message.items()},
            "text": message.get_content(),
        }
        print(json.dumps(kept), flush=True)
        return "250 kept"


def by_password(_server: SMTP, _session: Session, _envelope: Envelope, mechanism: str, given: LoginPassword) -> AuthResult:
    return AuthResult(success=given.password.decode() == SECRET, handled=False, auth_data=f"{mechanism} {given.login.decode()}")


async def main() -> None:
    tls = None
    if CERTIFICATE:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(CERTIFICATE)

    def serve() -> SMTP:
        return Server(
            Keep(),
            hostname="mail.test",
            tls_context=tls,
            require_starttls=bool(tls),
            auth_required=bool(SECRET),
            auth_require_tls=bool(tls),
            authenticator=by_password,
        )

    server = await asyncio.get_running_loop().create_server(serve, "127.0.0.1", int(PORT))
    await server.serve_forever()


asyncio.run(main())
