package standard

violations contains {"message": "the unit replicates asynchronously", "path": "spec.durability"} if {
	input.spec.durability != "synchronous"
}
