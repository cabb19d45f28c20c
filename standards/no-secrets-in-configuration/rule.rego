package standard

violations contains {"message": sprintf("the value %s looks like a secret", [name]), "path": sprintf("spec.values.%s", [name])} if {
	some name, value in input.spec.values
	regex.match(`(pass(word|wd|phrase)|pwd|secret|token|(access|api|private|secret|signing)[._-]?key)$`, lower(name))
	not regex.match(`^(|true|false)$`, value)
	not names_something(lower(name), value)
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
