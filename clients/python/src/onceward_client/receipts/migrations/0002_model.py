from django.db import migrations
from django.db.migrations.state import ModelState

from onceward_client.receipts.models import Receipt

state = ModelState.from_model(Receipt)


class Migration(migrations.Migration):
    dependencies = (("onceward_receipts", "0001_initial"),)
    operations = (
        migrations.SeparateDatabaseAndState([], [migrations.CreateModel("Receipt", list(state.fields.items()), state.options)]),
    )
