from django.contrib import admin
from django.urls import path
from django.views.generic import RedirectView

from documents import views

admin.site.site_header = "Document archive"

urlpatterns = [
    path("", RedirectView.as_view(pattern_name="admin:index")),
    path("admin/", admin.site.urls),
    path("documents/", views.index),
    path("documents/<int:pk>/file", views.download, name="download"),
    path("healthz", views.health),
]
