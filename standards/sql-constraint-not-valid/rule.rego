package standard

new_tables contains statement.table if {
	some statement in input.statements
	statement.kind == "create_table"
	not "if_not_exists" in statement.clauses
}

violations contains {"message": sprintf("%s is scanned while it is locked, unless a validated check implies the bounds of the partition", [partition]), "line": statement.line} if {
	some statement in input.statements
	statement.kind == "alter_table"
	"attach_partition" in statement.actions
	some partition in statement.objects
	partition != statement.table
	not partition in new_tables
}

violations contains {"message": sprintf("the constraint is validated while %s is locked", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	some lint in statement.lints
	lint in {"adding-foreign-key-constraint", "constraint-missing-not-valid"}
}

violations contains {"message": sprintf("%s is scanned while it is locked, because no validated check proves that %s is not null", [statement.table, column]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	some column in statement.unproven_not_null
}

violations contains {"message": sprintf("the constraint is validated while %s is locked", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	statement.is_new_table == false
	statement.kind == "alter_table"
	some column in statement.columns
	"check_constraint" in column.clauses
}

violations contains {"message": "the constraint is validated while all tables with the domain are locked", "line": statement.line} if {
	some statement in input.statements
	statement.kind == "alter_domain"
	statement.blocks_writes
	not "not_valid" in statement.clauses
}
