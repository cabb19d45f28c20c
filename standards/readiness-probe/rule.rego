package standard

violations contains {"message": "the application has no readiness probe", "path": "spec.probe"} if {
	not input.spec.sdk
	not input.spec.probe
	not input.spec.members
	not takes_no_requests
}

takes_no_requests if {
	input.spec.command == ""
	count(input.spec.routes) == 0
}
