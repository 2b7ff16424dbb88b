from decimal import Decimal

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import Count, F, OuterRef, Sum, Window
from django.db.models.functions import Rank
from django.test import TestCase, TransactionTestCase

from shop.models import Category, Product


class Shop(TestCase):
    fixtures = ("shop.json",)

    def test_the_admin_lists_adds_and_deletes(self):
        self.client.force_login(User.objects.create_superuser("root", password="secret"))
        products = "/admin/shop/product/"
        self.assertContains(self.client.get(products, {"q": "aga", "added__year": 2026}), "19.00")
        fields = {"name": "Chalk", "category": 7, "price": 2, "stock": 3, "labels": [1]}
        self.assertRedirects(self.client.post(products + "add/", fields), products)
        self.assertEqual(Product.objects.filter(labels=1).latest("id").worth, 6)
        self.assertContains(self.client.post(products + "add/", fields), "one_name")
        self.client.post("/admin/shop/category/7/delete/", {"post": "yes"})
        self.assertFalse(Product.objects.exists())
        self.assertContains(self.client.get("/admin/"), "Product object")

    def test_queries_join_group_and_rank(self):
        dearest = Product.objects.filter(category=OuterRef("pk")).order_by("-price")
        categories = Category.objects.annotate(
            count=Count("product"), worth=Sum("product__worth"), top=dearest.values("name")[:1]
        )
        found = categories.values_list("count", "worth", "top").get(parent__slug="all")
        self.assertEqual(found, (2, Decimal(19), "Agate"))
        ranked = Product.objects.annotate(rank=Window(Rank(), order_by="price")).filter(rank=1)
        self.assertEqual([it.name for it in ranked.iterator()], ["Basalt"])
        self.assertEqual(Product.objects.get(sizes__contains=[2], details__color="red").pk, 1)

    def test_writes_update_generated_fields_and_continue_the_sequence(self):
        Product.objects.select_for_update().filter(labels__name="Rare").update(stock=F("stock") + 2)
        self.assertEqual(Product.objects.get(pk=1).worth, 38)
        kept, added = Category.objects.bulk_create(
            [Category(slug="stones"), Category(slug="sand")],
            update_conflicts=True,
            unique_fields=["slug"],
            update_fields=["parent"],
        )
        self.assertEqual(kept.pk, 7)
        self.assertGreater(added.pk, 8)


class Commits(TransactionTestCase):
    reset_sequences = True

    def test_foreign_keys_are_checked_at_the_commit(self):
        with transaction.atomic():
            Product.objects.create(name="Early", category_id=1, price=1)
            Category.objects.create(slug="late")
        with self.assertRaises(IntegrityError), transaction.atomic():
            Product.objects.create(name="Orphan", category_id=2, price=1)
        self.assertEqual(Product.objects.count(), 1)

    def test_constraints_reject_rows(self):
        category = Category.objects.create(slug="stones")
        category.product_set.create(name="Agate", price=1)
        for name, price in (("AGATE", 1), ("Free", 0)):
            with self.assertRaises(IntegrityError):
                category.product_set.create(name=name, price=price)
