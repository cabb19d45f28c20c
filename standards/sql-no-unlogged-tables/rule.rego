package standard

violations contains {"message": sprintf("the table %s is unlogged", [statement.table]), "line": statement.line} if {
	some statement in input.statements
	"unlogged" in statement.keywords
}
