package standard

development := {"dev", "local", "test"}

# The values of each property that enable a debugging feature.
enabling := {
	"spring.h2.console.enabled": `^true$`,
	"server.error.includestacktrace": `^(always|on.*param)$`,
	"management.endpoints.web.exposure.include": `[*]|heapdump|(^|[, ])env($|[, ])`,
}

violations contains {"message": sprintf("%s enables a debugging feature", [property.path]), "path": property.path, "line": property.line} if {
	not development[input.profile]
	some property in input.properties
	parts := split(property.name, "[")
	pattern := enabling[parts[0]]
	regex.match(pattern, lower(property.value))
}

# Spring takes every other value for true, even an empty one.
violations contains {"message": sprintf("%s is not false", [property.path]), "path": property.path, "line": property.line} if {
	not development[input.profile]
	some property in input.properties
	property.name in {"debug", "trace"}
	property.value != "false"
}
