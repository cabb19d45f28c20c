package standard

# A name that ends in `key` counts as a secret, as in sm4.key or mchKey, unless the key is known to be public or to identify data.
is_secret_name(name) if {
	regex.match(`(pass(word|wd|phrase)s?|pwd|(^|[.]|db|key|store|user)pass|secrets?|token|credentials?|salt|keys?|(^|[.])sk)[0-9]*$`, name)
	not regex.match(`(cache|foreign|group|hash|header|idempotency|lock|message|partition|primary|pub|public|routing|sharding|sort)[.]?keys?$`, name)
}

violations contains {"message": sprintf("%s holds a secret", [property.path]), "path": property.path, "line": property.line} if {
	some property in input.properties

	# An element of a list has the name of the list.
	is_secret_name(regex.replace(property.name, `(\[[0-9]+\])+$`, ""))

	# Switches, file locations and encrypted values are not secrets.
	not regex.match(`^(true|false|classpath:.*|file:.*|/.*[.](key|pem)|[{]cipher[}].*|ENC[(].*|@.*@)?$`, property.value)
}

violations contains {"message": sprintf("%s holds a secret", [property.path]), "path": property.path, "line": property.line} if {
	some property in input.properties
	regex.match(`-----BEGIN [A-Z0-9 ]*PRIVATE KEY`, property.value)
}

violations contains {"message": sprintf("%s contains a password", [property.path]), "path": property.path, "line": property.line} if {
	some property in input.properties
	regex.match(`://[^/:@]*:[^/@]+@|^jdbc:oracle:[a-z0-9]+:[^/@]+/[^@]+@|(^|[?&;, ])(password|pwd|(client)?secret|access_token)=["']?[^&;,"' ]`, lower(property.value))
}
