from django.db import models


class Document(models.Model):
    title = models.CharField(max_length=200)
    file = models.FileField(upload_to="documents/%Y/%m")
    # Set by the worker.
    slug = models.TextField(editable=False)
    # Set by the nightly `measure_files`.
    size_bytes = models.BigIntegerField(null=True, editable=False)

    def __str__(self):
        return self.title
