package standard

violations contains {"message": sprintf("%s holds a secret", [property.path]), "path": property.path, "line": property.line} if {
	some property in input.properties
	regex.match(`(password|passwd|secret|token|(api|private|access|secret)[.]?key)$`, property.name)

	# Switches, file locations and encrypted values are not secrets.
	not regex.match(`^(true|false|classpath:.*|file:.*|[{]cipher[}].*|ENC[(].*|@.*@)?$`, property.value)
}

violations contains {"message": sprintf("%s contains a password", [property.path]), "path": property.path, "line": property.line} if {
	some property in input.properties
	regex.match(`://[^/:@]*:[^/@]+@|(^|[?&;, ])(password|pwd|(client)?secret)=["']?[^&;,"' ]`, lower(property.value))
}
