package standard

# A name that ends in KEY counts as a secret, as in SM4_KEY, unless the key is known to be public or to identify data.
is_secret_name(name) if {
	regex.match(`(pass(word|wd|phrase)s?|pwd|(^|_|db|key|store|user)pass|secrets?|token|salt|keys?|(^|_)sk)[0-9]*$`, name)
	not regex.match(`(cache|foreign|group|hash|header|idempotency|lock|message|partition|primary|pub|public|routing|sharding|sort)_?keys?$|^(old)?pwd$`, name)
}

violations contains {"message": sprintf("the variable %s looks like a secret", [name]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	is_secret_name(lower(name))
	not is_reference(value)
}

is_reference(value) if {
	startswith(value, "$(")
	endswith(value, ")")
	not startswith(value, "$(config.")
}
