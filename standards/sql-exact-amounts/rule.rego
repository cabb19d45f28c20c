package standard

inexact_types := {"double", "float", "float4", "float8", "money", "real"}

inexact_domains contains statement.table if {
	some statement in input.statements
	statement.kind == "create_domain"
	some column in statement.columns
	split(column.type, " ")[0] in inexact_types
}

is_amount(name) if {
	some word in ["amount", "balance", "interest", "money", "price", "principal", "salary", "total", "金额", "余额", "本金", "利息", "利率"]
	contains(name, word)
}

# These also occur within unrelated words.
is_amount(name) if {
	some word in split(name, "_")
	some ending in ["amt", "cost", "fee", "fees", "rate", "rates"]
	endswith(word, ending)
}

violations contains {"message": sprintf("the column %s has the type %s", [column.name, column.type]), "line": column.line} if {
	some statement in input.statements
	some column in statement.columns
	split(column.type, " ")[0] in (inexact_types | inexact_domains)
	is_amount(column.name)
}
