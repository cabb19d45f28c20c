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

# Whether the statement at this position, or a later one, gives the table a key.
is_keyed_again(table, position) if {
	some index, statement in input.statements
	index >= position
	statement.table == table
	"primary_key_constraint" in statement.clauses
}

violations contains {"message": sprintf("the table %s loses its primary key", [statement.table]), "line": statement.line} if {
	some position, statement in input.statements
	some constraint in statement.dropped_constraints
	constraint.type == "primary_key"
	not is_keyed_again(statement.table, position)
}

violations contains {"message": sprintf("the dropped constraint may be the key of %s", [statement.table]), "line": statement.line, "not_examined": true} if {
	some position, statement in input.statements
	some constraint in statement.dropped_constraints
	constraint.may_be_key
	not is_keyed_again(statement.table, position)
}
