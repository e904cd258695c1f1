"""Dependabot secrets, checked against GitHub's OpenAPI description. The API is nearly that of Actions secrets."""

from services import github_actions_secret


class Mock(github_actions_secret.Mock):
    variants = ("app", "organization")
    # GitHub has refused numbers here (cli/cli#6934).
    repository_ids = ("1", "2")

    def set_up(self) -> None:
        super().set_up()
        self.base = self.base.replace("/actions", "/dependabot")
