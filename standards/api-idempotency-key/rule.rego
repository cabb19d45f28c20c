package standard

violations contains {"message": sprintf("%s does not require an Idempotency-Key", [operation.name]), "path": operation.path} if {
	some operation in input.operations
	operation.method == "post"
	not "header.idempotency-key" in operation.required
}
