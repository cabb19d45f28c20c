# Upgrades the packages of one drained server, and reboots the server. `dujiang host maintain` drains and checks a host.
- name: Patch and reboot
  hosts: all
  gather_facts: false
  vars:
    wanted: []
    apt_arguments: --with-new-pkgs upgrade
  tasks:
    - import_tasks: upload.yaml

    # A running engine must not load a library or a helper program of another version.
    - name: Stop the agent and its databases
      shell: "! systemctl --quiet is-active dujiang || systemctl stop dujiang"

    - import_tasks: apt.yaml

    - name: Show the result
      debug: { msg: "{{ apt.stdout_lines | select('match', 'Setting up|[0-9]+ upgraded') | list }}" }

    - name: Reboot
      reboot:
        # A container shares the boot ID with its host, so the start time of systemd is part of the identity of a boot.
        boot_time_command: sh -c 'cat /proc/sys/kernel/random/boot_id; cut -d " " -f 22 /proc/1/stat'
        reboot_timeout: 1200
