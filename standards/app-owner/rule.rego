package standard

violations contains {"message": "the application has no owner", "path": "spec.owner"} if {
	not input.spec.owner
}
