package standard

keyed_later contains statement.table if {
	some statement in input.statements
	statement.kind == "alter_table"
	"primary_key_constraint" in statement.clauses
}

# A partition gets the key of its parent.
keyed_later contains statement.objects[1] if {
	some statement in input.statements
	"attach_partition" in statement.actions
}

violations contains {"message": sprintf("the table %s has no primary key", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.kind in {"create_table", "create_table_as", "select_into"}
	count({clause | some clause in statement.clauses; clause in {"like_clause", "partition_of", "primary_key_constraint", "temp"}}) == 0
	not statement.table in keyed_later
}

violations contains {"message": sprintf("the dropped constraint may be the key of %s", [statement.table]), "line": statement.line, "not_examined": true} if {
	some statement in input.statements
	statement.kind == "alter_table"
	statement.is_new_table
	"drop_constraint" in statement.actions
	not "primary_key_constraint" in statement.clauses
}
