package standard

violations contains {"message": sprintf("the index build blocks writes to %s", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.kind == "create_index"
	statement.is_new_table == false
	not "concurrently" in statement.keywords
}

violations contains {"message": "a concurrent index build cannot run in a transaction", "line": statement.line} if {
	some statement in input.statements
	statement.kind == "create_index"
	"concurrently" in statement.keywords
	statement.in_transaction
}
