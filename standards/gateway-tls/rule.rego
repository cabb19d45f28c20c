package standard

violations contains {"message": "the gateway serves plain HTTP", "path": "spec.gateway.plain_http"} if {
	object.get(input.spec.gateway, "plain_http", false)
}
