# Installs the hosts of a manifest. A second run completes an interrupted run, and changes nothing on a complete host.
- name: Install the packages
  tags: packages
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  vars:
    wanted: "{{ packages.host + further_packages }}"
    # Upgrading an engine on all hosts at once is not safe, so `setup patch` does that. A new version of Dujiang is safe,
    # because no process uses it until `dujiang platform upgrade` selects it.
    apt_arguments: install dujiang={{ version }} {{ missing }}
  tasks:
    - import_tasks: upload.yaml

    - name: Mask the distribution's services
      script: "{{ bundle }}/mask-engines"
      register: masked
      changed_when: masked.stdout | trim != ''

    - import_tasks: apt.yaml

- name: Create the platform, and join the hosts
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  vars:
    # A file named init or join exists here while that command has not succeeded.
    pending: /var/lib/dujiang-setup
    states: "{{ dict(groups.all | zip(groups.all | map('extract', hostvars, ['state', 'stdout']))) }}"
    control_hosts: "{{ groups.all | map('extract', hostvars) | selectattr('is_control') | map(attribute='inventory_hostname') | list }}"
    is_new_platform: "{{ states.values() | unique | list == ['new'] }}"
    founder: "{{ control_hosts[0] if is_new_platform else (states | dict2items | selectattr('value', 'eq', 'init') | map(attribute='key') | first | default('')) }}"
    # The control host that issues the tokens.
    sponsor: "{{ founder or (control_hosts | select('in', states | dict2items | selectattr('value', 'eq', 'installed') | map(attribute='key') | list) | first | default('')) }}"
  tasks:
    - name: Read the state of each host
      shell: |
        if [ -e /var/lib/dujiang/LOCKED ]; then echo locked
        elif [ -e {{ pending }}/init ]; then echo init
        elif [ ! -e /var/lib/dujiang/host.json ]; then echo new
        elif [ -e {{ pending }}/join ]; then echo join
        else echo installed
        fi
      register: state
      changed_when: false

    # A run for some of the hosts could find only new hosts, and would then create a second platform.
    - name: Check that all hosts take part
      assert:
        that: ansible_play_hosts | length == groups.all | length
        fail_msg: every host of the manifest must be reachable, and --limit is not allowed
        quiet: true
      run_once: true

    - name: Check that a control host can admit the others
      assert:
        that: sponsor != '' and state.stdout != 'locked'
        fail_msg: "{{ 'the data directory is locked; run dujiang disk unlock' if state.stdout == 'locked' else 'no control host is installed; see StoreRestore in docs/runbooks/control-plane.md' }}"
        quiet: true

    - name: Encrypt the data directory
      command:
        argv: "{{ ['dujiang', 'disk', 'encrypt'] + encrypt }}"
      when: encrypt and state.stdout == 'new'

    - name: Create the platform
      when: inventory_hostname == founder
      block:
        - name: Copy the manifest
          copy: { src: "{{ manifest }}", dest: "{{ pending }}/", mode: "0600", directory_mode: "0700" }

        - name: Run dujiang init
          shell: |
            set -e
            cd {{ pending }}
            touch init
            dujiang init --file {{ manifest | basename | quote }} --host {{ inventory_hostname }}
            rm -r {{ pending }}
          register: init

        - name: Note the password, which is shown only once
          debug: { msg: "{{ init.stdout_lines }}" }

    - name: Create a token for each new host
      command: dujiang token create --host {{ inventory_hostname }}
      delegate_to: "{{ sponsor }}"
      register: token
      throttle: 1
      when: state.stdout == 'new' and inventory_hostname != founder
      # The output is the token, but the reason of a failure must be visible.
      no_log: true
      failed_when: false

    - name: Check the token
      assert:
        that: token is skipped or token.rc == 0
        fail_msg: "{{ token.stderr | default('') }}"
        quiet: true

    - name: Copy the token
      copy: { content: "{{ token.stdout }}", dest: "{{ cache }}/token", mode: "0600" }
      when: token is not skipped

    # etcd admits one new member at a time.
    - name: Run dujiang join
      shell: |
        set -e
        mkdir -p {{ pending }}
        touch {{ pending }}/join
        dujiang join {{ '' if token is skipped else cache + '/token' }} --control https://{{ hostvars[sponsor].ansible_host }}:7000
        rm -rf {{ pending }} {{ cache }}/token
      throttle: 1
      when: state.stdout in ['new', 'join'] and inventory_hostname != founder
