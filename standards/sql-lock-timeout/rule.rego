package standard

violations contains {"message": "the statement locks a live table without a lock timeout", "line": statement.line} if {
	some statement in input.statements
	statement.kind in {"alter_table", "drop_table", "truncate"}
	statement.is_new_table == false
	statement.has_lock_timeout == false
}
