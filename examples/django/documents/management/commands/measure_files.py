from django.core.management.base import BaseCommand

from documents.models import Document


class Command(BaseCommand):
    help = "Records the size of each new file."

    def handle(self, *args, **options):
        documents = Document.objects.filter(size_bytes=None).order_by("id")
        for document in documents:
            document.size_bytes = document.file.size
            document.save(update_fields=["size_bytes"])

        self.stdout.write(f"files measured: {len(documents)}")
