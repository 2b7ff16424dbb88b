from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Group",
            [
                ("id", models.AutoField(primary_key=True)),
                ("slug", models.SlugField(unique=True)),
                ("parent", models.ForeignKey("shop.group", models.SET_NULL, null=True, blank=True)),
            ],
        ),
        migrations.CreateModel(
            "Tag",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("name", models.CharField(max_length=20, db_index=True)),
            ],
        ),
        migrations.CreateModel(
            "Product",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("title", models.CharField(max_length=80)),
                ("category", models.ForeignKey("shop.group", models.CASCADE)),
                ("labels", models.ManyToManyField("shop.tag", blank=True)),
                ("price", models.DecimalField(max_digits=8, decimal_places=2)),
            ],
        ),
    )
