package standard

violations contains {"message": "the statement locks a live table without a lock timeout", "line": statement.line} if {
	some statement in input.statements
	statement.blocks_writes
	statement.has_lock_timeout == false
}
