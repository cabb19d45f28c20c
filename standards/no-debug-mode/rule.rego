package standard

commands contains array.concat([input.spec.command], input.spec.args)

commands contains process.command if {
	some process in object.get(input.spec, "processes", {})
}

violations contains {"message": sprintf("%s enables debug mode", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	endswith(upper(name), "DEBUG")
	lower(value) in {"1", "on", "true", "yes"}
}

violations contains {"message": sprintf("the argument %s enables debug mode", [argument]), "path": "spec.command"} if {
	some command in commands
	some argument in split(concat(" ", command), " ")
	some prefix in ["--debug", "--inspect", "-agentlib:jdwp"]
	startswith(argument, prefix)
}
