package standard

# The first allowed version: CVE-2021-44832, CVE-2022-25845 and CVE-2024-53677.
minimum := {"log4j-core": "2.17.1", "fastjson": "1.2.83", "struts2-core": "6.4.0"}

# Pads each number, so that versions compare as text.
padded(version) := [concat("", [substring("000000", 0, 6 - min([count(part), 6])), part]) | some part in split(version, ".")]

violations contains {"message": sprintf("%s %s is older than %s", [component.name, component.version, first]), "path": component.path} if {
	some component in input.components
	first := minimum[component.name]
	concat(".", padded(component.version)) < concat(".", padded(first))
}
