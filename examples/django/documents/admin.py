import django_rq
from django import forms
from django.contrib import admin
from django.db import models, transaction
from django.urls import reverse
from django.utils.html import format_html

from documents.jobs import assign_slug
from documents.models import Document


@admin.register(Document)
class DocumentAdmin(admin.ModelAdmin):
    list_display = ["title", "slug", "size_bytes", "download"]
    search_fields = ["title"]
    # The default widget links to the bucket, which is private.
    formfield_overrides = {models.FileField: {"widget": forms.FileInput}}

    def download(self, document):
        return format_html('<a href="{}">{}</a>', reverse("download", args=[document.pk]), document.file.name)

    def save_model(self, request, document, form, change):
        super().save_model(request, document, form, change)
        transaction.on_commit(lambda: django_rq.enqueue(assign_slug, document.pk))
