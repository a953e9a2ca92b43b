# Set up a faultline cluster with Ansible, from the files that `fab provision` generated.
#
# bench/suite/host_state.py describes the host variables. pyinfra_deploy.py takes the same steps.
- name: Set up a faultline cluster
  hosts: all
  gather_facts: false
  vars:
    ansible_host: "{{ address }}"
    ansible_user: root
    ansible_ssh_private_key_file: "{{ login_key }}"
    ansible_ssh_common_args: -o UserKnownHostsFile={{ known_hosts }}
    ansible_python_interpreter: "{{ python }}"
    ansible_pipelining: true
    # The hosts share root's home directory with this machine.
    ansible_remote_tmp: /run/ansible

  tasks:
    - name: Create the users
      ansible.builtin.user:
        name: "{{ item }}"
        system: true
        home: /nonexistent
        create_home: false
        shell: /usr/sbin/nologin
      loop: "{{ users }}"

    - name: Create the directories
      ansible.builtin.file:
        path: "{{ item.path }}"
        state: directory
        owner: "{{ item.owner }}"
        group: "{{ item.group }}"
        mode: "{{ item.mode }}"
      loop: "{{ directories }}"

    - name: Look for the Python environment
      ansible.builtin.stat:
        path: "{{ virtualenv }}/.complete"
        get_checksum: false
      register: marker

    - name: Set up the Python environment
      when: not marker.stat.exists
      block:
        - name: Upload the bundle
          ansible.builtin.copy:
            src: "{{ bundle }}"
            dest: "{{ folder }}/run/bundle.pyz"
            mode: "644"

        - name: Install the Python environment
          ansible.builtin.shell:
            cmd: "{{ python }} -I bundle.pyz {{ virtualenv }} && rm bundle.pyz"
            chdir: "{{ folder }}/run"

    - name: Link to the Python environment
      ansible.builtin.file:
        path: "{{ folder }}/env"
        src: "{{ virtualenv }}"
        state: link

    - name: Upload the files
      ansible.builtin.copy:
        src: "{{ item.source }}"
        dest: "{{ item.path }}"
        owner: "{{ item.owner }}"
        group: "{{ item.group }}"
        mode: "{{ item.mode }}"
      loop: "{{ files }}"
      register: uploads
      notify: Files changed

    - name: Start supervisord
      ansible.builtin.command:
        cmd: "{{ folder }}/env/bin/supervisord -c {{ folder }}/etc/supervisord.conf"
        creates: "{{ folder }}/run/supervisord.pid"
      register: start
      notify: Load the Redis functions

  handlers:
    - name: Load the Redis functions
      ansible.builtin.command: "{{ load_functions }}"

    # Stopping first means that no program restarts twice if programs.conf has also changed.
    - name: Stop the programs that read wc.json
      ansible.builtin.command: "{{ supervisorctl }} stop {{ config_readers }}"
      when:
        - start is not changed
        - folder ~ "/etc/wc.json" in uploads.results | select("changed") | map(attribute="dest")
      listen: Files changed

    - name: Update and start the programs
      ansible.builtin.shell: "{{ supervisorctl }} update && {{ supervisorctl }} start all"
      when: start is not changed
      listen: Files changed

    - name: Wait until the host can take a job
      ansible.builtin.shell: "{{ await_ready }}"
      listen: Files changed
