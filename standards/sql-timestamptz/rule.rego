package standard

violations contains {"message": sprintf("the column %s has no time zone", [column.name]), "line": column.line} if {
	some statement in input.statements
	some column in statement.columns
	split(column.type, " ")[0] == "timestamp"
	not endswith(column.type, "with time zone")
}
