"""redis-om: models in hashes and in JSON, and queries on them."""

import datetime

from redis_om import (
    Coordinates,
    EmbeddedJsonModel,
    Field,
    GeoFilter,
    HashModel,
    JsonModel,
    MigrationError,
    Migrator,
    get_redis_connection,
)

JOINED = datetime.date(2020, 1, 2)


def create_indexes(connection, models):
    if not connection.get_connection_kwargs().get("db"):
        Migrator().run()
        return
    # The migrator refuses other databases by itself. docs/reference/clients.md gives these lines.
    try:
        Migrator().run()
    except MigrationError:
        for model in models:
            model.db().execute_command(f"FT.CREATE {model.Meta.index_name} {model.redisearch_schema()}")
    else:
        raise AssertionError("redis-om accepts other databases now: update docs/reference/clients.md")


def use_hashes(customer):
    andrew = customer(last_name="Brookins", age=38, joined=JOINED).save()
    for age in (50, 100):
        customer(last_name="Smith", age=age, joined=JOINED).save()
    assert customer.get(andrew.pk) == andrew
    assert len(list(customer.all_pks())) == 3
    assert [each.age for each in customer.find(customer.last_name == "Smith").sort_by("-age").all()] == [100, 50]
    assert customer.find(~(customer.last_name == "Smith") | (customer.age >= 100)).count() == 2
    andrew.update(age=51)
    assert customer.find((customer.last_name == "Brookins") & (customer.age > 50)).first() == andrew
    assert customer.find(customer.age <= 50).delete() == 1
    assert customer.find().count() == 2


def use_documents(member, address):
    ada = member(bio="She runs marathons", skills=["c++", "go"], address=address(city="San Antonio")).save()
    member(bio="He bakes bread", skills=["go"], address=address(city="Portland")).save()
    assert member.get(ada.pk) == ada
    assert member.find(member.address.city == "San Antonio").all() == [ada]
    assert member.find(member.skills << ["c++"]).all() == [ada]
    assert member.find(member.skills << ["go"]).count() == 2
    assert member.find(member.bio % "running").all() == [ada]
    member.delete(ada.pk)
    assert member.find().count() == 1


def use_places(shop):
    oslo = shop(at=(59.91, 10.75)).save()
    shop(at=(60.39, 5.32)).save()
    assert shop.find(shop.at == GeoFilter(longitude=10.7, latitude=59.9, radius=10, unit="km")).all() == [oslo]


def run(url):
    connection = get_redis_connection(url=url)

    class Customer(HashModel, index=True):
        last_name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        joined: datetime.date

        class Meta:
            database = connection

    class Address(EmbeddedJsonModel, index=True):
        city: str = Field(index=True)

        class Meta:
            embedded = True
            database = connection

    class Member(JsonModel, index=True):
        bio: str = Field(index=True, full_text_search=True)
        skills: list[str] = Field(index=True)
        address: Address

        class Meta:
            database = connection

    class Shop(JsonModel, index=True):
        at: Coordinates = Field(index=True)

        class Meta:
            database = connection

    create_indexes(connection, (Customer, Member, Shop))
    use_places(Shop)
    use_hashes(Customer)
    use_documents(Member, Address)
