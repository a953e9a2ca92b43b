# Set up a Redis cache with Ansible. pyinfra_server.py takes the same steps, and explains why
# neither of them uses the init script.
- name: Set up a Redis cache
  hosts: all
  gather_facts: false
  vars:
    ansible_host: "{{ address }}"
    ansible_user: root
    ansible_ssh_private_key_file: "{{ login_key }}"
    ansible_ssh_common_args: -o UserKnownHostsFile={{ known_hosts }}
    ansible_python_interpreter: /usr/bin/python3
    ansible_pipelining: true
    # The hosts share root's home directory with this machine.
    ansible_remote_tmp: /run/ansible
    daemon: start-stop-daemon --pidfile /run/cache.pid
    start: >-
      {{ daemon }} --start --background --make-pidfile --chuid redis --chdir /var/lib/cache
      --exec /usr/bin/redis-server -- cache.conf
      && timeout 30 sh -c 'until redis-cli -p 7000 -e ping; do sleep 0.02; done'

  tasks:
    - name: Install Redis
      ansible.builtin.apt:
        name: redis-server

    - name: Create the directory
      ansible.builtin.file:
        path: /var/lib/cache
        state: directory
        owner: redis
        mode: "750"

    - name: Write the configuration
      ansible.builtin.template:
        src: cache.conf.j2
        dest: /var/lib/cache/cache.conf
        mode: "644"
      notify: Restart the server

    - name: Start the server
      ansible.builtin.shell: "{{ daemon }} --status || { {{ start }}; }"
      register: first_start
      changed_when: first_start.stdout != ""

  handlers:
    - name: Restart the server
      ansible.builtin.shell: "{{ daemon }} --stop --retry 10 && {{ start }}"
      when: first_start is not changed
      throttle: 1
