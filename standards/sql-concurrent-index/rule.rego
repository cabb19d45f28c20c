package standard

violations contains {"message": sprintf("%s blocks writes, because it lacks CONCURRENTLY", [replace(statement.kind, "_", " ")]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	some lint in statement.lints
	startswith(lint, "require-concurrent-")
}

violations contains {"message": sprintf("the index of the constraint is built while %s is locked", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	some lint in statement.lints
	lint in {"adding-serial-primary-key-field", "disallowed-unique-constraint"}
}

violations contains {"message": "a concurrent change cannot run in a transaction", "line": statement.line} if {
	some statement in input.statements
	statement.kind in {"alter_table", "create_index", "drop_index", "reindex"}
	"concurrently" in statement.keywords
	statement.in_transaction
}
