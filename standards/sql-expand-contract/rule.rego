package standard

# Only what is listed here leaves the previous release working.
safe_kinds := {
	"analyze", "begin", "cluster", "comment_on", "commit", "compound_select", "copy", "create_aggregate",
	"create_collation", "create_domain", "create_extension", "create_function", "create_index", "create_materialized_view",
	"create_operator", "create_procedure", "create_schema", "create_sequence", "create_statistics", "create_table",
	"create_table_as", "create_text_search_configuration", "create_text_search_dictionary", "create_trigger", "create_type",
	"create_view", "drop_statistics", "grant", "insert", "lock", "paren_select", "refresh", "reindex", "release_savepoint",
	"reset", "rollback", "savepoint_create", "select", "select_into", "set", "set_constraints", "update", "vacuum",
	"values",
}

safe_actions := {
	"add_column", "add_constraint", "add_value", "attach_index_partition", "attach_partition", "cluster_on",
	"grant_default_privileges", "option_owned_by", "owner_to", "replica_identity", "reset_options", "set_compression",
	"set_default", "set_logged", "set_options", "set_statistics", "set_storage", "set_without_cluster",
	"validate_constraint",
}

is_safe(action, _) if action in safe_actions

# Replacing a constraint by one of its type is the only way to widen it.
is_safe(action, dropped_constraints) if {
	action == "drop_constraint"
	every constraint in dropped_constraints {
		constraint.is_replaced
	}
}

violations contains {"message": sprintf("%s can break the previous release", [replace(statement.kind, "_", " ")]), "line": statement.line} if {
	some statement in input.statements
	input.is_contract == false
	statement.is_new_table == false
	statement.is_opaque == false
	count(statement.actions) == 0
	not statement.kind in safe_kinds
}

violations contains {"message": sprintf("%s can break the previous release", [replace(action, "_", " ")]), "line": statement.line} if {
	some statement in input.statements
	input.is_contract == false
	statement.is_new_table == false
	some action in statement.actions
	not is_safe(action, statement.dropped_constraints)
}

violations contains {"message": "a query in the statement can delete rows that the previous release needs", "line": statement.line} if {
	some statement in input.statements
	input.is_contract == false
	not statement.kind in {"create_function", "create_procedure", "create_rule", "delete", "merge"}
	some clause in ["delete", "merge"]
	clause in statement.clauses
}

violations contains {"message": "the statement runs code or changes a system catalog, so its effects are unknown", "line": statement.line, "not_examined": true} if {
	some statement in input.statements
	input.is_contract == false
	statement.is_opaque
}
