package standard

suffixes := ["PASSWORD", "PASSWD", "SECRET", "TOKEN", "API_KEY", "PRIVATE_KEY", "ACCESS_KEY"]

violations contains {"message": sprintf("the variable %s looks like a secret", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	some suffix in suffixes
	endswith(upper(name), suffix)
	not is_reference(value)
}

is_reference(value) if {
	startswith(value, "$(")
	endswith(value, ")")
	not startswith(value, "$(config.")
}
