"""Holds Breccia to the suite's requirements for PostgreSQL, except those that shared fixtures need.

One unsupported feature in a fixture would fail hundreds of tests of other features.
"""

from sqlalchemy import ForeignKeyConstraint
from sqlalchemy.dialects.postgresql import base, provision
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.testing import exclusions
from test.requirements import DefaultRequirements

MISSING = {
    "comments": [
        "comment_reflection",
        "comment_reflection_full_unicode",
        "constraint_comment_reflection",
    ],
    "descending indexes": ["indexes_with_ascdesc"],
    "foreign keys": [
        "foreign_keys",
        "foreign_key_constraint_reflection",
        *(name for name in dir(DefaultRequirements) if "_constraint_option_reflection_" in name),
        "cross_schema_fk_reflection",
        "self_referential_foreign_keys",
    ],
    "other schemas": ["schemas", "default_schema_name_switch"],
    "temporary tables": [
        "temp_table_reflection",
        "temp_table_reflect_indexes",
        "temp_table_names",
        "has_temp_table",
    ],
    "views": ["views", "materialized_views", "temporary_views", "create_or_replace_view"],
}


class Requirements(DefaultRequirements):
    pass


for feature, requirements in MISSING.items():
    for name in requirements:
        assert name in dir(DefaultRequirements), name
        reason = f"Breccia has no {feature}"
        setattr(Requirements, name, property(lambda _, reason=reason: exclusions.closed(reason)))


@provision.post_configure_engine.for_db("postgresql")
def omit_comments(*_arguments: object) -> None:
    """Replaces the suite's own setup, which creates extensions."""
    base.PGDialect.supports_comments = False
    base.PGDialect.supports_constraint_comments = False


@compiles(ForeignKeyConstraint, "postgresql")
def omit_foreign_key(*_arguments: object, **_options: object) -> None:
    """Fixtures declare foreign keys regardless of the requirements."""
