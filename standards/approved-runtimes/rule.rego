package standard

violations contains {"message": sprintf("%s is not an approved runtime", [program]), "path": "spec.command"} if {
	parts := split(input.spec.command, "/")
	program := parts[count(parts) - 1]
	some retired in ["mono", "perl", "php", "ruby"]
	trim_right(program, "0123456789.") == retired
}

violations contains {"message": "Python 2 is not an approved runtime", "path": "spec.command"} if {
	contains(input.spec.command, "python2")
}
