# Makes the servers of each pool an Incus cluster with OVN, and adds the pool to the platform. Can be repeated.
# The result meets the requirements in docs/cloud/networks.md. All connections to OVN need a certificate of the pool's own CA.
- name: Set up the pools
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  vars:
    first: "{{ members[0] }}"
    is_first: "{{ inventory_hostname == first }}"
    # Raft needs a majority, so two members would be less available than one.
    central: "{{ members[:3] if members | length >= 3 else members[:1] }}"
    central_urls: "{{ central | map('extract', pool.servers) | map('regex_replace', '^', 'ssl:') | list }}"
    northbound: "{{ central_urls | map('regex_replace', '$', ':6641') | join(',') }}"
    southbound: "{{ central_urls | map('regex_replace', '$', ':6642') | join(',') }}"
    wanted: "{{ packages.cloud | difference([] if inventory_hostname in central else ['ovn-central']) }}"
    apt_arguments: install {{ missing }}
    pki: /etc/ovn/pki
    ca: /etc/ovn/ca
    tls: --private-key={{ pki }}/key.pem --certificate={{ pki }}/cert.pem --ca-cert={{ pki }}/ca.pem
  tasks:
    # A fence finds a server's OVN chassis by the name of its Incus member.
    - name: Check the host name and the uplink
      shell: test "$(hostname --short)" = {{ inventory_hostname | quote }} && test -e /sys/class/net/{{ pool.uplink.interface | quote }}
      changed_when: false

    - name: Read the platform's client certificate
      command: dujiang pool certificate
      delegate_to: localhost
      vars: { ansible_become: false }
      run_once: true
      register: platform_certificate
      changed_when: false

    - import_tasks: upload.yaml

    # The other packages are installed later, because they start OVN, which needs its certificates.
    - name: Install OpenSSL
      command: { cmd: "{{ offline_apt }} install openssl", creates: /usr/bin/openssl }

    - name: Create the directory for the keys
      file: { path: "{{ pki }}", state: directory, mode: "0700" }

    - name: Create the pool's CA
      shell:
        cmd: >-
          umask 077 && mkdir -p {{ ca }} &&
          openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650
          -subj {{ ('/CN=OVN of ' + pool.name) | quote }} -keyout {{ ca }}/key.pem -out {{ ca }}/cert.pem
        creates: "{{ ca }}/cert.pem"
      when: is_first

    - name: Request a certificate for each server
      shell:
        cmd: >-
          openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes
          -subj /CN={{ inventory_hostname | quote }} -addext subjectAltName=IP:{{ ansible_host | quote }} -keyout {{ pki }}/key.pem
        creates: "{{ pki }}/cert.pem"
      register: request

    - name: Issue the certificate
      shell:
        cmd: cat {{ ca }}/cert.pem && openssl x509 -req -days 3650 -copy_extensions copy -CA {{ ca }}/cert.pem -CAkey {{ ca }}/key.pem
        stdin: "{{ request.stdout }}"
      delegate_to: "{{ first }}"
      register: issued
      when: request is changed

    - name: Install the certificates
      copy:
        content: "{{ (issued.stdout | regex_findall('(?s)-----BEGIN.*?END CERTIFICATE-----'))[index] }}\n"
        dest: "{{ pki }}/{{ item }}"
        mode: "0600"
      loop: [ca.pem, cert.pem]
      loop_control: { index_var: index }
      when: request is changed

    # The packages start OVN, which creates its databases from these options.
    - name: Configure OVN
      copy:
        dest: /etc/default/{{ item }}
        mode: "0644"
        content: >
          OVN_CTL_OPTS="--ovn-northd-nb-db={{ northbound }} --ovn-northd-sb-db={{ southbound }}
          {% for user in ['controller', 'northd', 'nb-db', 'sb-db'] %}
          --ovn-{{ user }}-ssl-key={{ pki }}/key.pem --ovn-{{ user }}-ssl-cert={{ pki }}/cert.pem --ovn-{{ user }}-ssl-ca-cert={{ pki }}/ca.pem
          {% endfor %}
          {% for db in ['nb', 'sb'] %}
          --db-{{ db }}-cluster-local-proto=ssl --db-{{ db }}-cluster-local-addr={{ ansible_host }}
          {% if not is_first %} --db-{{ db }}-cluster-remote-proto=ssl --db-{{ db }}-cluster-remote-addr={{ pool.servers[first] }} {% endif %}
          {% endfor %}"
      loop: [ovn-central, ovn-host]

    - import_tasks: apt.yaml

    - name: Start the services
      systemd: { name: "{{ item }}", state: started, enabled: true }
      loop: "{{ ['openvswitch-switch', 'ovn-host', 'incus.socket'] + (['ovn-central'] if inventory_hostname in central else []) }}"

    - name: Open OVN's databases to the holders of certificates
      shell: |
        set -e
        for db in nb:6641 sb:6642; do
          ctl="ovn-${db%:*}ctl --no-leader-only --timeout 60"
          [ -n "$($ctl get-connection)" ] || { $ctl set-connection "pssl:${db#*:}"; echo changed; }
        done
      register: listeners
      changed_when: listeners.stdout != ''
      retries: 30
      delay: 2
      until: listeners is succeeded
      when: is_first

    - name: Connect each server to OVN
      shell: |
        set -e
        before=$(ovs-vsctl get open . external_ids)
        ovs-vsctl set open . external_ids:ovn-remote='"{{ southbound }}"' external_ids:ovn-encap-type=geneve \
          external_ids:ovn-encap-ip={{ ansible_host }} external_ids:hostname={{ inventory_hostname }}
        [ "$before" = "$(ovs-vsctl get open . external_ids)" ] || echo changed
        ovn-sbctl --db {{ southbound }} {{ tls }} --timeout 10 --bare --columns hostname list chassis | grep -qxF {{ inventory_hostname }}
      register: chassis
      changed_when: chassis.stdout != ''
      retries: 30
      delay: 2
      until: chassis is succeeded

    - name: Read whether Incus is in a cluster
      command: incus query /1.0/cluster
      register: cluster
      changed_when: false

    # The cluster is enabled last, so that a second run completes an interrupted run.
    - name: Create the Incus cluster
      shell: |
        set -e
        incus config set core.https_address={{ ansible_host }}:8443 network.ovn.northbound_connection={{ northbound }} \
          network.ovn.ca_cert="$(cat {{ pki }}/ca.pem)" network.ovn.client_cert="$(cat {{ pki }}/cert.pem)" network.ovn.client_key="$(cat {{ pki }}/key.pem)"
        incus storage show dujiang || incus storage create dujiang {{ pool.storage.driver | quote }} source={{ pool.storage.source | quote }} </dev/null
        incus network show dujiang || incus network create dujiang --type physical parent={{ pool.uplink.interface | quote }} \
          ipv4.gateway={{ pool.uplink.gateway | quote }} ipv4.routes={{ pool.spec.address_range | quote }} \
          ipv4.ovn.ranges={{ pool.uplink.router_range | quote }} dns.nameservers={{ pool.uplink.name_servers | join(',') | quote }} </dev/null
        incus cluster enable {{ inventory_hostname }}
      when: is_first and not (cluster.stdout | from_json).enabled

    - name: Create a token for each further server
      command: incus cluster add --quiet {{ inventory_hostname }}
      delegate_to: "{{ first }}"
      register: token
      throttle: 1
      no_log: true
      when: not is_first and not (cluster.stdout | from_json).enabled

    - name: Join the Incus cluster
      command:
        cmd: incus admin init --preseed
        stdin: "{{ {'cluster': membership} | to_json }}"
      vars:
        membership:
          enabled: true
          server_address: "{{ ansible_host }}:8443"
          cluster_token: "{{ token.stdout }}"
          member_config:
            - { entity: storage-pool, name: dujiang, key: source, value: "{{ pool.storage.source }}" }
            - { entity: network, name: dujiang, key: parent, value: "{{ pool.uplink.interface }}" }
      throttle: 1
      when: token is not skipped

    - name: Create the volume on which Incus stages exports and imports
      shell: |
        set -e
        target="--target {{ inventory_hostname }}"
        [ -z "$(incus config get storage.backups_volume $target)" ] || exit 0
        incus storage volume show dujiang staging $target || incus storage volume create dujiang staging $target </dev/null
        incus config set storage.backups_volume=dujiang/staging $target
      register: staging
      changed_when: staging.stdout != ''
      throttle: 1

    - name: Let Incus trust the platform
      shell:
        cmd: |
          set -e
          certificate=$(cat)
          fingerprint=$(echo "$certificate" | openssl x509 -outform DER | sha256sum | cut -c 1-64)
          incus config trust show "$fingerprint" >/dev/null 2>&1 && exit 0
          echo "$certificate" | incus config trust add-certificate - --name dujiang
          echo changed
        stdin: "{{ platform_certificate.stdout }}"
      register: trust
      changed_when: trust.stdout != ''
      when: is_first

    - name: Read the fingerprint of the cluster's certificate
      shell: openssl x509 -in /var/lib/incus/cluster.crt -outform DER | sha256sum | cut -c 1-64
      register: fingerprint
      changed_when: false
      when: is_first

    - name: Add the pool to the platform
      command:
        cmd: dujiang apply -f -
        stdin: "{{ {'kind': 'Pool', 'metadata': {'name': pool.name}, 'spec': pool.spec | combine({'incus': incus})} | to_json }}"
      vars:
        ansible_become: false
        incus: { url: "https://{{ pool.servers[first] }}:8443", fingerprint: "{{ fingerprint.stdout }}", storage_pool: dujiang }
      delegate_to: localhost
      register: applied
      changed_when: "'unchanged' not in applied.stdout"
      when: is_first

    - name: Wait until the pool is ready
      command: dujiang wait pool {{ pool.name | quote }} --for condition=Ready
      vars: { ansible_become: false }
      delegate_to: localhost
      changed_when: false
      when: is_first
