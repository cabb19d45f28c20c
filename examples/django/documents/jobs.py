"""Jobs of the RQ worker."""

from django.utils.text import slugify

from documents.models import Document


def assign_slug(pk):
    document = Document.objects.get(pk=pk)
    document.slug = slugify(document.title, allow_unicode=True)
    document.save(update_fields=["slug"])
