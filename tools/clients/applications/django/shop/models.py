from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Lower, Now


class Category(models.Model):
    slug = models.SlugField(unique=True)
    parent = models.ForeignKey("self", models.SET_NULL, null=True, blank=True)


class Label(models.Model):
    name = models.CharField(max_length=40, db_index=True)


class Product(models.Model):
    name = models.CharField(max_length=80, db_comment="As printed")
    category = models.ForeignKey(Category, models.CASCADE)
    labels = models.ManyToManyField(Label, blank=True)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    stock = models.PositiveIntegerField(db_default=0)
    worth = models.GeneratedField(
        expression=F("price") * F("stock"),
        output_field=models.DecimalField(max_digits=12, decimal_places=2),
        db_persist=True,
    )
    sizes = ArrayField(models.IntegerField(), default=list, blank=True)
    details = models.JSONField(default=dict, blank=True)
    added = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table_comment = "For sale"
        indexes = (
            models.Index(fields=["-added"], include=["name"], name="newest"),
            models.Index(fields=["price"], condition=Q(stock__gt=0), name="available"),
        )
        constraints = (
            models.CheckConstraint(condition=Q(price__gt=0), name="has_price"),
            models.UniqueConstraint(Lower("name"), "category", name="one_name"),
        )
