package standard

violations contains {"message": sprintf("%s is not set", [field]), "path": sprintf("spec.%s", [field])} if {
	not input.spec.sdk
	some field in ["cpu_millis", "memory_mib"]
	object.get(input.spec, field, 0) == 0
}
