package standard

suffixes := ["PASSWORD", "PASSWD", "SECRET", "TOKEN", "API_KEY", "PRIVATE_KEY", "ACCESS_KEY"]

violations contains {"message": sprintf("the variable %s looks like a secret", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, _ in input.spec.env
	some suffix in suffixes
	endswith(upper(name), suffix)
}
