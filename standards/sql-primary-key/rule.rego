package standard

violations contains {"message": sprintf("the table %s has no primary key", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.kind == "create_table"
	count({clause | some clause in statement.clauses; clause in {"like_clause", "partition_of", "primary_key_constraint"}}) == 0
}
