package standard

violations contains {"message": "a migration without a transaction has several statements", "line": statement.line} if {
	input.is_transactional == false
	some index, statement in input.statements
	index == 1
}
