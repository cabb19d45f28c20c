package standard

# A name that ends in KEY counts as a secret, as in SM4_KEY, unless the key is known to be public or to identify data.
is_secret_name(name) if {
	regex.match(`(pass(word|wd|phrase)s?|pwd|(^|_|db|key|store|user)pass|secrets?|token|salt|keys?|(^|_)sk)[0-9]*$`, name)
	not regex.match(`(cache|foreign|group|hash|header|idempotency|lock|message|partition|primary|pub|public|routing|sharding|sort)_?keys?$|^(old)?pwd$`, name)
}

violations contains {"message": sprintf("the variable %s looks like a secret", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	is_secret_name(lower(name))
	not is_harmless(value)
	not names_something(lower(name), value)
}

violations contains {"message": sprintf("the variable %s contains a password", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	not is_secret_name(lower(name))
	regex.match(password_in_url, lower(value))
}

violations contains {"message": "a command contains a password", "path": "spec.command"} if {
	some command in commands
	regex.match(password_in_command, lower(command))
}

violations contains {"message": sprintf("the variable %s contains a password", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	regex.match(`_OPT(ION)?S$`, name)
	regex.match(password_in_command, lower(value))
}

commands contains concat(" ", input.spec.args)

commands contains concat(" ", process.command) if {
	some process in object.get(input.spec, "processes", {})
}

# A value that begins with `$` refers to a variable.
password_in_url := `://[^/:@? ]*:["']?[^/@? $"'][^/@? ]*@|[?&;](password|pwd)=["']?[^&; $"']`

password_in_command := concat("|", [password_in_url, `(^| )[a-z0-9._-]*(password|passwd|secret)=["']?[^ $"']`])

# A reference to a variable, alone or as in `Bearer $(secret.token)`. A configuration value is stored in plain text.
is_harmless(value) if {
	regex.match(`^((Basic|Bearer) )?[$][(].*[)]$`, value)
	not contains(value, "$(config.")
}

# Empty values, switches, file locations, encrypted values, and Spring's placeholders without a default.
is_harmless(value) if regex.match(`^(|true|false|(classpath|file):.*|/.*[.](key|pem)|[{]cipher[}].*|ENC[(].*|[$][{][^:]*[}])$`, value)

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
