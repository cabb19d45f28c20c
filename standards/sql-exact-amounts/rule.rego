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
	some ending in ["amt", "bal", "cost", "fee", "fees", "rate", "rates"]
	endswith(word, ending)
}

# Schemas abbreviate freely, as in zhye for 账户余额, so only a name that shows a measurement is known not to be an amount.
measurements := {
	"accuracy", "altitude", "confidence", "distance", "duration", "embedding", "height", "humidity", "lat", "latency",
	"latitude", "lng", "lon", "longitude", "ms", "probability", "rank", "score", "seconds", "similarity", "speed",
	"temperature", "weight", "width",
}

is_measurement(name) if {
	some word in split(name, "_")
	word in measurements
}

violations contains {"message": sprintf("the column %s has the type %s, and may hold an amount", [column.name, column.type]), "line": column.line, "not_examined": true} if {
	some statement in input.statements
	statement.kind != "create_domain"
	some column in statement.columns
	split(column.type, " ")[0] in (inexact_types | inexact_domains)
	not is_amount(column.name)
	not is_measurement(column.name)
}

violations contains {"message": sprintf("the column %s has the type %s", [column.name, column.type]), "line": column.line} if {
	some statement in input.statements
	some column in statement.columns
	split(column.type, " ")[0] in (inexact_types | inexact_domains)
	is_amount(column.name)
}
