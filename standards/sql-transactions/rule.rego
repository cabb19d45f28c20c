package standard

violations contains {"message": "transactions are nested or unbalanced", "line": statement.line} if {
	some statement in input.statements
	some lint in statement.lints
	lint in {"ban-uncommitted-transaction", "transaction-nesting"}
}

violations contains {"message": "vacuum cannot run in a transaction", "line": statement.line} if {
	some statement in input.statements
	statement.kind == "vacuum"
	statement.in_transaction
}

violations contains {"message": sprintf("%s is scanned while the transaction blocks writes to it", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_table_locked
	statement.kind in {"delete", "merge", "update"}
}

violations contains {"message": sprintf("%s is scanned while the transaction blocks writes to it", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	"validate_constraint" in statement.actions
	true in {statement.is_table_locked, statement.blocks_writes}
}
