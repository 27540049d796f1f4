# Serves the admin site for articles.
from blog.models import Article
from django.contrib import admin
from django.urls import path

admin.site.register(Article, list_display=["title", "author"], list_filter=["author"], search_fields=["title"])
urlpatterns = [path("admin/", admin.site.urls)]
