package standard

violations contains {"message": "the tenant has no budget", "path": "spec.budget"} if {
	not input.budget_minor
}
