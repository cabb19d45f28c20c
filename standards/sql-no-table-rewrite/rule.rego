package standard

serial_types := {
	"bigserial", "serial", "serial2", "serial4", "serial8", "smallserial",
}

violations contains {"message": sprintf("a generated column or a volatile default rewrites %s while it is locked", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	"adding-field-with-default" in statement.lints
	some clause in ["call_expr", "generated_constraint"]
	clause in statement.clauses
}

violations contains {"message": sprintf("a column of type %s rewrites %s while it is locked", [column.type, statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	"add_column" in statement.actions
	some column in statement.columns
	column.type in (serial_types | {name | some name in statement.constrained_domains})
}

violations contains {"message": sprintf("%s can rewrite %s while it is locked", [replace(action, "_", " "), statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	some action in statement.actions
	action in {"set_access_method", "set_expression", "set_logged", "set_tablespace", "set_type", "set_unlogged"}
}

violations contains {"message": sprintf("%s rewrites a table while it is locked", [statement.kind]), "line": statement.line} if {
	some statement in input.statements
	statement.kind in {"cluster", "refresh", "vacuum"}
	statement.blocks_writes
}
