# Has Alembic compare the models with the database and apply the difference, and checks that none is left.
from alembic.autogenerate import compare_metadata, produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from blog import Base, engine

with engine.begin() as connection:
    context = MigrationContext.configure(connection)
    for step in produce_migrations(context, Base.metadata).upgrade_ops.ops:
        for operation in getattr(step, "ops", [step]):
            Operations(context).invoke(operation)

with engine.connect() as connection:
    assert compare_metadata(MigrationContext.configure(connection), Base.metadata) == []
