"""Finds the time zone of the host's sessions. The cluster's own sessions can't show it, because they set UTC."""


def select_time_zone(role: str) -> str:
    """Return a query for the ``zone`` with which a role logs in, and whether it ``is_of_role``, and not of all roles.

    :param role: SQL for the role's oid.
    """
    return f"""
SELECT zone, is_of_role FROM (
    SELECT substr(setting, length('TimeZone=') + 1), setrole <> 0, (setdatabase = 0)::int
    FROM pg_db_role_setting, unnest(setconfig) AS setting WHERE setting ^@ 'TimeZone=' AND setrole IN (0, {role})
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    UNION ALL (SELECT setting, false, 2 FROM pg_file_settings WHERE lower(name) = 'timezone' AND error IS NULL
        ORDER BY seqno DESC LIMIT 1)
    UNION ALL SELECT 'UTC', false, 3
) AS settings (zone, is_of_role, rank) ORDER BY is_of_role DESC, rank LIMIT 1"""
