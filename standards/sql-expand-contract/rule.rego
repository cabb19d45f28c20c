package standard

violations contains {"message": sprintf("%s breaks the previous release", [replace(clause, "_", " ")]), "line": statement.line} if {
	input.is_contract == false
	some statement in input.statements
	statement.kind in {"alter_table", "drop_table"}
	statement.is_new_table == false
	some clause in statement.clauses
	clause in {"drop_column", "drop_table", "rename_column", "rename_to", "set_not_null", "set_type"}
}
