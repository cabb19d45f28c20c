package standard

violations contains {"message": sprintf("%s was removed", [old.name]), "path": "paths"} if {
	some key, old in input.previous
	old.is_deprecated == false
	not input.operations[key]
}
