package standard

violations contains {"message": sprintf("the column %s has the type %s", [column.name, column.type]), "line": column.line} if {
	some statement in input.statements
	some column in statement.columns
	split(column.type, " ")[0] in {"double", "float", "float4", "float8", "money", "real"}
	some word in ["amount", "balance", "fee", "interest", "price", "rate", "total"]
	contains(column.name, word)
}
