package standard

is_amount(field) if {
	some word in ["amount", "amt", "balance", "fee", "interest", "money", "price", "principal", "salary", "金额", "余额", "本金", "利息"]
	contains(lower(field), word)
}

# These also occur within unrelated words, such as global.
is_amount(field) if regex.match(`(^|[._-])(bal|cost|BAL|COST)($|[._A-Z-])|[a-z](Bal|Cost)($|[^a-z])`, field)

violations contains {"message": sprintf("%s has the floating-point amount %s", [operation.name, field]), "path": operation.path} if {
	some operation in input.operations
	some fields in [operation.request, operation.response]
	some field, kind in fields
	kind == "number"
	is_amount(field)
}
