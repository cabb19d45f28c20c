package standard

violations contains {"message": sprintf("the unit has %d replicas", [count(input.spec.replicas)]), "path": "spec.replicas"} if {
	count(input.spec.replicas) < 3
}
