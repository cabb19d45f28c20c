package standard

violations contains {"message": sprintf("the required column %s has no default", [column.name]), "line": column.line} if {
	some statement in input.statements
	statement.kind == "alter_table"
	statement.is_new_table == false
	some column in statement.columns
	"not_null_constraint" in column.clauses
	column.has_default == false
	not "generated_constraint" in column.clauses
}
