package standard

commands contains array.concat([input.spec.command], input.spec.args)

commands contains process.command if {
	some process in object.get(input.spec, "processes", {})
}

executables contains command[0] if {
	some command in commands
}

# Any word of a shell script may be a program.
executables contains word if {
	some command in commands
	command[0] == "/bin/sh"
	some word in split(concat(" ", command), " ")
}

violations contains {"message": sprintf("%s is not an approved runtime", [program]), "path": "spec.command"} if {
	some executable in executables
	parts := split(executable, "/")
	program := parts[count(parts) - 1]
	some retired in ["mono", "perl", "php", "ruby"]
	trim_right(program, "0123456789.") == retired
}

violations contains {"message": "Python 2 is not an approved runtime", "path": "spec.command"} if {
	some executable in executables
	contains(executable, "python2")
}
