package standard

violations contains {"message": "the application runs in one data center", "path": "spec.data_centers"} if {
	count(input.spec.data_centers) == 1
}
