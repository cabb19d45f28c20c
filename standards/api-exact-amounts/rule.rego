package standard

violations contains {"message": sprintf("%s has the floating-point amount %s", [operation.name, field]), "path": operation.path} if {
	some operation in input.operations
	some fields in [operation.request, operation.response]
	some field, kind in fields
	kind == "number"
	some word in ["amount", "balance", "fee", "price"]
	contains(lower(field), word)
}
