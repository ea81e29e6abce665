from argparse import ArgumentParser
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError

from onceward_client import Onceward, Unavailable


class Command(BaseCommand):
    help = "Publishes the unsent events, and deletes expired receipts. Run it every minute."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--database", default="default", help="the alias of the database with the receipts")

    def handle(self, *_: Any, **options: Any) -> None:
        arguments = {name: value for name, value in settings.ONCEWARD.items() if name != "database"}
        try:
            with Onceward(**arguments) as onceward:
                swept = onceward.sweep(options["database"])
        except (Unavailable, ValueError) as error:
            raise CommandError(f"the receipts are not swept: {error}") from error
        self.stdout.write(f"events published: {swept.published}, receipts deleted: {swept.deleted}")
        if swept.refused:
            raise CommandError(f"events that the cluster refuses: {swept.refused}")
