package standard

violations contains {"message": sprintf("%s no longer returns %s with its type", [new.name, field]), "path": new.path} if {
	some key, old in input.previous
	new := input.operations[key]
	some field, kind in old.response
	object.get(new.response, field, null) != kind
}
