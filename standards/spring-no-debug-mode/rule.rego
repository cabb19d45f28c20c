package standard

is_exempt if {
	input.profile in {"dev", "local", "test"}
	not input.is_active
}

# In the name of a variable, an underscore can stand for a dot or a hyphen, so names are compared without dots.
compact(name) := replace(name, ".", "")

# One search selects the few properties that the rules below concern, because a document can have thousands.
names := concat("\n", [entry.name | some entry in input.properties])

candidate_names := {name | some name in regex.find_n(`(?m)^.*(console|debug|exposure|security|servlet|trace).*$`, names, -1)}

candidates := [entry | some entry in input.properties; candidate_names[entry.name]]

# The values of each property that enable a debugging feature.
enabling := {
	"spring.h2.console.enabled": `^(true|on|yes|1)$`,
	"server.error.includestacktrace": `^(always|on.*param)$`,
	"management.security.enabled": `^(false|off|no|0)$`,
}

# Other actuators reveal data or change the application: gateway adds routes, jolokia runs code, and shutdown stops the process.
harmless_actuators := {"", "flyway", "health", "info", "liquibase", "metrics", "prometheus", "sbom"}

violations contains {"message": sprintf("%s exposes the actuator %s", [property.path, actuator]), "path": property.path, "line": property.line} if {
	not is_exempt
	some property in candidates
	startswith(property.name, "management.endpoints.web.exposure.include")
	some item in split(lower(property.value), ",")
	actuator := trim_space(item)
	not actuator in harmless_actuators
}

# Druid's console shows SQL statements, sessions and connection URLs. Its prefix depends on the starter.
violations contains {"message": sprintf("%s enables a debugging feature", [property.path]), "path": property.path, "line": property.line} if {
	not is_exempt
	some property in candidates
	endswith(compact(property.name), "statviewservletenabled")
	lower(property.value) in {"1", "on", "true", "yes"}
}

violations contains {"message": sprintf("%s enables a debugging feature", [property.path]), "path": property.path, "line": property.line} if {
	not is_exempt
	some property in candidates
	parts := split(property.name, "[")
	some name, pattern in enabling
	compact(name) == compact(parts[0])
	regex.match(pattern, lower(property.value))
}

# Spring takes every other value for true, even an empty one.
violations contains {"message": sprintf("%s is not false", [property.path]), "path": property.path, "line": property.line} if {
	not is_exempt
	some property in candidates
	property.name in {"debug", "trace"}
	property.value != "false"
}
