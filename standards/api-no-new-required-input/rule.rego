package standard

violations contains {"message": sprintf("%s now requires %s", [new.name, field]), "path": new.path} if {
	some key, old in input.previous
	new := input.operations[key]
	some field in new.required
	not field in old.required
}
