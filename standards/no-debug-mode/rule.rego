package standard

violations contains {"message": sprintf("%s enables debug mode", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	endswith(upper(name), "DEBUG")
	lower(value) in {"1", "on", "true", "yes"}
}

violations contains {"message": sprintf("the argument %s enables debug mode", [argument]), "path": "spec.command"} if {
	some argument in input.spec.args
	some prefix in ["--debug", "--inspect", "-agentlib:jdwp"]
	startswith(argument, prefix)
}
