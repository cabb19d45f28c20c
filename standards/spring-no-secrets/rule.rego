package standard

# Every call compiles its pattern again, and a document can have thousands of properties. Each pattern therefore searches
# all names at once, one name per line.
names := concat("\n", [entry.name | some entry in input.properties])

# An element of a list has the name of the list.
names_ending_in(pattern) := {name | some name in regex.find_n(concat("", [`(?m)^.*(`, pattern, `)(\[[0-9]+\])*$`]), names, -1)}

# A name that ends in `key` counts as a secret, as in sm4.key or mchKey, unless the key is known to be public or to identify data.
secret_names := names_ending_in(`(pass(word|wd|phrase)s?|pwd|(^|[.]|db|key|store|user)pass|secrets?|token|credentials?|salt|keys?|(^|[.])sk)[0-9]*`)

public_names := names_ending_in(`(cache|foreign|group|hash|header|idempotency|lock|message|partition|primary|pub|public|routing|sharding|sort)[.]?keys?`)

violations contains {"message": sprintf("%s holds a secret", [property.path]), "path": property.path, "line": property.line} if {
	count(secret_names) > 0
	some property in input.properties
	secret_names[property.name]
	property.value != ""
	not public_names[property.name]
	not names_something(property.name, property.value)

	# Switches, file locations and encrypted values are not secrets.
	not regex.match(`^(true|false|classpath:.*|file:.*|/.*[.](key|pem)|[{]cipher[}].*|ENC[(].*|@.*@)$`, property.value)
}

# Values are searched at once too. A value can have several lines, so NUL separates them.
values := concat("\u0000", [entry.value | some entry in input.properties])

violations contains {"message": sprintf("%s holds a secret", [property.path]), "path": property.path, "line": property.line} if {
	contains(values, "PRIVATE KEY")
	some property in input.properties
	contains(property.value, "PRIVATE KEY")
	regex.match(`-----BEGIN [A-Z0-9 ]*PRIVATE KEY`, property.value)
}

embedded_password := `://[^/:@\x00]*:[^/@\x00]+@|(^|\x00)jdbc:oracle:[a-z0-9]+:[^/@\x00]+/[^@\x00]+@|(^|[?&;, \x00])(password|pwd|(client)?secret|access_token)=["']?[^&;,"' \x00]`

violations contains {"message": sprintf("%s contains a password", [property.path]), "path": property.path, "line": property.line} if {
	some found in {trim_left(text, "\u0000") | some text in regex.find_n(embedded_password, lower(values), -1)}
	some property in input.properties
	contains(lower(property.value), found)
	regex.match(embedded_password, lower(property.value))
}

# Some names sound like a secret, but hold the name of a header or an entry, an address, or a limit. Both the name and the
# value must show that, because a secret can look like any of these.
names_something(name, value) if {
	regex.match(`(keys?|token)$`, name)
	regex.match(`^(Authorization|Bearer|[Xx](-([A-Z]?[a-z]{1,13}|[A-Z]{1,8}))+)$`, value)
}

names_something(name, value) if {
	regex.match(`(header|param|parameter|cookie|claim|field)s?[a-z._-]{0,9}(key|token)$`, name)
	regex.match(`^(authorization|api[_-]?key|((access|auth|csrf|id|refresh)[_-]?)?token)$`, lower(value))
}

names_something(name, value) if {
	regex.match(`(attribute|business|claim|config|context|data|field|mdc|redis|trace)[._-]?keys?$`, name)
	not regex.match(`aes|cipher|crypt|jwt|kms|secret|secur|sign|sm[234]`, concat(" ", [name, lower(value)]))
	regex.match(`^[a-z]{1,13}([A-Z][a-z]{1,12}|[._:-][a-z]{1,13}){0,4}:?$`, value)
}

names_something(name, value) if {
	regex.match(`(^|[._-])(endpoint|link|page|path|route|uri|url)s?[._-]|(change|forgot|reset)[._-]?password$`, name)
	regex.match(`^(https?://[a-z0-9.:-]+)?(/(v[0-9]|[*]+|[a-z]{1,13}[0-9]?([A-Z][a-z]{2,12}|[._-][a-z]{1,13})*))+/?$`, value)
}

names_something(name, value) if {
	regex.match(`(^|[._-])(expire|expiration|max|timeout|ttl|validity)[a-z._-]{0,9}(keys|token)$`, name)
	regex.match(`^[0-9]{1,9}(ms|[smhd])?$`, value)
}
