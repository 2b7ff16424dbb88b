from django.contrib import admin
from django.urls import path

from shop.models import Category, Label, Product

admin.site.register([Category, Label])
admin.site.register(
    Product,
    list_display=["name", "category", "worth"],
    list_filter=["category", "labels"],
    search_fields=["name"],
    date_hierarchy="added",
)
urlpatterns = [path("admin/", admin.site.urls)]
