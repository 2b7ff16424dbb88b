from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models
from django.db.models import F, Q
from django.db.models.functions import Lower, Now

KEY = {"auto_created": True, "primary_key": True, "serialize": False, "verbose_name": "ID"}


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (
        migrations.RenameModel("Group", "Category"),
        migrations.RenameModel("Tag", "Label"),
        migrations.RenameField("product", "title", "name"),
        *(
            migrations.AlterField(model, "id", models.BigAutoField(**KEY))
            for model in ("category", "label", "product")
        ),
        migrations.AlterField("label", "name", models.CharField(max_length=40, db_index=True)),
        migrations.AlterField(
            "product", "name", models.CharField(max_length=80, db_comment="As printed")
        ),
        migrations.AlterModelTableComment("product", "For sale"),
        migrations.AddField("product", "stock", models.PositiveIntegerField(db_default=0)),
        migrations.AddField(
            "product",
            "worth",
            models.GeneratedField(
                expression=F("price") * F("stock"),
                output_field=models.DecimalField(max_digits=12, decimal_places=2),
                db_persist=True,
            ),
        ),
        migrations.AddField(
            "product", "sizes", ArrayField(models.IntegerField(), default=list, blank=True)
        ),
        migrations.AddField("product", "details", models.JSONField(default=dict, blank=True)),
        migrations.AddField(
            "product", "added", models.DateTimeField(db_default=Now(), editable=False)
        ),
        migrations.AddIndex(
            "product", models.Index(fields=["-added"], include=["name"], name="newest")
        ),
        migrations.AddIndex(
            "product", models.Index(fields=["price"], condition=Q(stock__gt=0), name="available")
        ),
        migrations.AddConstraint(
            "product", models.CheckConstraint(condition=Q(price__gt=0), name="has_price")
        ),
        migrations.AddConstraint(
            "product", models.UniqueConstraint(Lower("name"), "category", name="one_name")
        ),
    )
