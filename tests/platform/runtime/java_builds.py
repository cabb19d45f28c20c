"""Deploys one Spring Boot program with Gradle, and with the Maven wrapper.

The script needs root, a running platform, and the variables that suite.py describes.
"""

import shutil
import sys
from pathlib import Path

sys.dont_write_bytecode = True

from applications import WORKSPACE
from clients import Client
from cluster import EXIT_FAILED, run, unique
from deployments import member, replace, report

PROGRAM = Path(__file__).parent / "programs/greeter"
TEXT = "text/src/main/java/greeter/text/Text.java"
WRAPPED_MAVEN = "3.9.11"
POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  <parent><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-parent</artifactId><version>4.2.0</version></parent>
  <artifactId>greeter</artifactId>
  <dependencies>
    <dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-webmvc</artifactId></dependency>
  </dependencies>
  <build><plugins><plugin><groupId>org.springframework.boot</groupId><artifactId>spring-boot-maven-plugin</artifactId></plugin></plugins></build>
</project>
"""


def greeting():
    return Client("greeter.localhost").request("/").json()


def gradle():
    project = shutil.copytree(PROGRAM, Path(WORKSPACE.name, unique("greeter")))
    (project / "web/build/libs").mkdir(parents=True)
    (project / "web/build/libs/outdated.jar").write_text("left by a local build")
    member().run("app", "deploy", project)
    assert greeting() == ["你好"]

    replace(project / TEXT, '"你好"', "MISSING")
    error = member().run("app", "deploy", project, status=EXIT_FAILED).rpartition("Gradle reports")
    assert error[1] and f"{TEXT}:5: error: cannot find symbol" in error[2], error

    # Only a library of the project itself changes.
    replace(project / TEXT, "MISSING", '"再见"')
    member().run("app", "deploy", project)
    assert greeting() == ["再见"]


def maven_wrapper():
    project = Path(WORKSPACE.name, unique("greeter"))
    for module in ["text", "web"]:
        shutil.copytree(PROGRAM / module / "src", project / "src", dirs_exist_ok=True)
    (project / "dujiang.yaml").write_text((PROGRAM / "dujiang.yaml").read_text().replace("module: web", "java: { maven_args: [--show-version] }"))
    (project / "pom.xml").write_text(POM)
    run("mvn", "--quiet", "--file", project / "pom.xml", "wrapper:wrapper", f"-Dmaven={WRAPPED_MAVEN}")

    # As Git for Windows checks the script out.
    wrapper = project / "mvnw"
    wrapper.write_bytes(wrapper.read_bytes().replace(b"\n", b"\r\n"))
    wrapper.chmod(0o644)

    assert f"Apache Maven {WRAPPED_MAVEN}" in member().run("app", "deploy", project)
    assert greeting() == ["你好"]


if __name__ == "__main__":
    with WORKSPACE:
        gradle()
        maven_wrapper()
        report("passed")
