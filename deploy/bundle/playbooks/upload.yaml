# Tasks that check every server, and copy to it the packages that `apt-get {{ apt_arguments }}` needs. They install nothing.
# The variable `missing` in those arguments lists the packages of `wanted` that the server lacks. apt.yaml then runs the command.
- name: Read the operating system
  command: sh -c '. /etc/os-release; echo "$ID $VERSION_ID $(dpkg --print-architecture)"; df --output=avail --block-size=1G /var | tail -n 1'
  register: system
  changed_when: false

- name: Check the operating system and the free space
  assert:
    that:
      - system.stdout_lines[0] == 'debian 12 ' + architecture
      - system.stdout_lines[1] | int >= 3
    fail_msg: >-
      this bundle needs Debian 12 on {{ architecture }} and 3 GiB free in /var,
      but the server has {{ system.stdout_lines[0] }} and {{ system.stdout_lines[1] | trim }} GiB
    quiet: true

- name: List the installed packages
  command: dpkg-query --show --showformat='${Package} ${db:Status-Status}\n'
  register: installed
  changed_when: false

- name: Find the missing packages
  set_fact:
    missing: "{{ wanted | difference(installed.stdout | regex_findall('(?m)^(.+) installed$')) | map('quote') | join(' ') }}"
    offline_apt: "{{ cache }}/offline-apt {{ cache }} {{ checksums['packages/Packages'] }}"

- name: Copy the index of the packages
  copy: { src: "{{ bundle }}/{{ item }}", dest: "{{ cache }}/", mode: preserve }
  loop: [offline-apt, packages/Packages]

- name: Ask apt which files it needs
  command: "{{ offline_apt }} --print-uris {{ apt_arguments }}"
  register: uris
  changed_when: false

- name: Collect those files
  command:
    cmd: tar --create --file {{ scratch }}/{{ inventory_hostname }}.tar --directory {{ bundle | quote }}/packages --files-from -
    stdin: "{{ files | map('urldecode') | join('\n') }}"
  vars:
    ansible_become: false
    files: "{{ uris.stdout | regex_findall(\"(?m)^'file:.*/([^/]+)' \") }}"
  delegate_to: localhost
  register: collected
  when: files

- name: Copy those files
  unarchive: { src: "{{ scratch }}/{{ inventory_hostname }}.tar", dest: "{{ cache }}", owner: root, group: root }
  when: collected is changed

- name: Delete the local copy
  file: { path: "{{ scratch }}/{{ inventory_hostname }}.tar", state: absent }
  vars: { ansible_become: false }
  delegate_to: localhost
  when: collected is changed
