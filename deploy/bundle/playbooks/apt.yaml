# Installs the packages that upload.yaml has copied.
- name: Run apt-get
  shell: "{{ offline_apt }} {{ apt_arguments }} && rm -f {{ cache }}/*.deb"
  register: apt
  changed_when: "'Setting up' in apt.stdout"
