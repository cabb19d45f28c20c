package standard

violations contains {"message": "the API has no OpenAPI document", "path": "spec.openapi"} if {
	not input.spec.openapi
}
