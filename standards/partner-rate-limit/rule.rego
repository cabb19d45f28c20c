package standard

violations contains {"message": "the rate limit exceeds 1,000 requests per second", "path": "spec.requests_per_second"} if {
	object.get(input.spec, "key_sha256", "") != ""
	input.spec.requests_per_second > 1000
}
