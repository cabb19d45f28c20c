"""The phases of the package proof share their containers, and resume after a failure. Scripts stand in for the build and the proof."""

from verify.builds import PROGRAMS
from verify.execution import PACKAGE_PROOF

from .repository import RepositoryTest

MAKEFILE = f"sm-tls:\nrelease-tools:\n\tmkdir -p target/release/examples && cd target/release && touch {' '.join(PROGRAMS)}\n"
# The arguments are PROGRAMS --keep DIRECTORY PHASE. A phase after the installation needs the file that the installation leaves.
PROOF = """#!/bin/sh -e
echo "$4" >> target/ran
case $4 in
  install) touch "$3/installed" ;;
  destroy) ;;
  *) test -e "$3/installed"; test ! -e "target/$4-fails" ;;
esac
"""


class Phases(RepositoryTest):
    def declare_phases(self, *entries):
        self.declare("".join(f'[[part]]\nminutes = 1\nsetup = ["install"]\n{entry}\n' for entry in entries))
        self.write("Makefile", MAKEFILE)
        for name, text in [("scripts/install-deps", "#!/bin/sh\n"), (PACKAGE_PROOF, PROOF)]:
            self.write(name, text)
            (self.root / name).chmod(0o755)
        self.commit()

    def test_phases_with_other_arguments_get_their_own_containers(self):
        self.declare_phases('phases = ["install"]', 'name = "previous"\nphases = ["install", "upgrade"]\narguments = ["--from-previous"]')
        self.verify(0, "run", "package/install", "previous/upgrade")
        self.assertEqual(self.take_ran(), ["install", "destroy", "install", "upgrade", "destroy"])

    def test_new_phase_keeps_its_place_among_phases_that_passed_earlier(self):
        self.declare_phases('phases = ["install", "restore"]')
        self.verify(0, "run")
        self.take_ran()

        self.declare_phases('phases = ["install", "upgrade", "restore"]')
        self.write("Cargo.lock", "changed")
        self.commit()
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["install", "upgrade", "restore", "destroy"])

    def test_phase_without_containers_installs_them_first(self):
        self.declare_phases('phases = ["install", "upgrade", "restore", "support"]')
        self.write("target/upgrade-fails", "")
        self.verify(1, "run")
        self.assertEqual(self.take_ran(), ["install", "upgrade", "destroy", "install", "restore", "support", "destroy"])
        self.assertEqual(self.result("package/support")["notes"], ["ran after install, restore"])

        (self.root / "target/upgrade-fails").unlink()
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["install", "upgrade", "destroy"])
