# The model from which Django generates its migration.
from django.conf import settings
from django.db import models


class Article(models.Model):
    title = models.CharField(max_length=100, unique=True)
    text = models.TextField()
    author = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
