from django.contrib.auth.decorators import permission_required
from django.http import FileResponse, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404

from documents.models import Document

reader_required = permission_required("documents.view_document", login_url="admin:login")


@reader_required
def index(request):
    documents = Document.objects.order_by("id").values("id", "title", "slug", "size_bytes")
    return JsonResponse({"documents": list(documents)})


@reader_required
def download(request, pk):
    return FileResponse(get_object_or_404(Document, pk=pk).file.open(), as_attachment=True)


def health(request):
    return HttpResponse("ok\n")
