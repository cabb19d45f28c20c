package standard

violations contains {"message": sprintf("the constraint is validated while %s is locked", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	"add_constraint" in statement.clauses
	some clause in ["check_constraint", "foreign_key_constraint"]
	clause in statement.clauses
	not "not_valid" in statement.clauses
}
