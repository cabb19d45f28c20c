package standard

violations contains {"message": "the application has no readiness probe", "path": "spec.probe"} if {
	not input.spec.sdk
	not input.spec.probe
}
