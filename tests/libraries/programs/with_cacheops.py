"""django-cacheops. Its scripts find the keys of cached queries in sets."""

import os

import django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=os.environ["REDIS_URL"],
    CACHEOPS={"auth.*": {"ops": "all", "timeout": 600}},
)
django.setup()


def main():
    from cacheops import invalidate_all, invalidate_model
    from django.contrib.auth.models import Group
    from django.db import connection

    def names():
        return [group.name for group in Group.objects.order_by("name")]

    def rename_unnoticed(name):
        connection.cursor().execute("UPDATE auth_group SET name = %s", [name])

    call_command("migrate", verbosity=0)
    assert names() == []
    Group.objects.create(name="first")
    assert names() == ["first"]
    rename_unnoticed("second")
    assert names() == ["first"]
    invalidate_model(Group)
    assert names() == ["second"]
    rename_unnoticed("third")
    invalidate_all()
    assert names() == ["third"]


main()
